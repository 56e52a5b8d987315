"""The parts of `make test-gpu` that measure. Each is a program, which tests/on_gpu.py runs."""
