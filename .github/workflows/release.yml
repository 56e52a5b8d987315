# For a tag such as v0.12.0: the wheel and the manual's site, as the run's artifacts. Nothing is published.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  UV_TORCH_BACKEND: cpu

jobs:
  build:
    runs-on: ubuntu-latest
    container:
      image: python:3.14-bookworm
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - run: make setup
      - run: .venv/bin/uv build --wheel
      - name: The tag is the wheel's version
        run: ls "dist/clipmill-${GITHUB_REF_NAME#v}-py3-none-any.whl"
      - run: make docs
      - uses: actions/upload-artifact@v4
        with:
          name: wheel
          path: dist/*.whl
          if-no-files-found: error
      - uses: actions/upload-artifact@v4
        with:
          name: site
          path: build/site
          if-no-files-found: error
