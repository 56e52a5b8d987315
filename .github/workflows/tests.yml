# For every change, as parallel jobs: the targets of .ci/run and the CPU image.
# At night: the long tests and coverage.
name: tests

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  UV_TORCH_BACKEND: cpu

jobs:
  change:
    name: ${{ matrix.target }}
    if: github.event_name != 'schedule'
    runs-on: ubuntu-latest
    # As root on Debian, `make` installs the system packages itself.
    container:
      image: python:3.14-bookworm
      options: --init --shm-size 4g
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        target:
          - test
          - test-ci FOLDER=curation
          - test-ci FOLDER=model
          - test-ci FOLDER=pipelines
          - test-ci FOLDER="deploy networks outside_trainers stored workers test_*.py"
          - test-gpu
          - test-install VERSIONS=short
          - docs
          - lint-workflow
    steps: &steps
      - uses: actions/checkout@v5
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: make ${{ matrix.target }}

  image:
    if: github.event_name != 'schedule'
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - run: docker build -f deploy/Dockerfile -t clipmill:cpu --build-arg TORCH_BACKEND=cpu .
      - run: docker run --rm --network none --shm-size 2g --entrypoint sh clipmill:cpu -c "$(cat tests/deploy/in_image.sh)"

  night:
    name: ${{ matrix.target }}
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    # The tests of lost nodes make network namespaces.
    container:
      image: python:3.14-bookworm
      options: --init --shm-size 4g --privileged
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        target:
          - test-long FOLDER=curation
          - test-long FOLDER=model
          - test-long FOLDER=pipelines
          - test-long FOLDER="deploy networks outside_trainers stored workers"
          - test-long FOLDER="test_*.py"
          - properties
          - sequences
          - coverage
    steps: *steps
