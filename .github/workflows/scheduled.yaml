# The checks that are too long for each change, or whose results change without one.
name: Scheduled

on:
  schedule:
    - cron: "17 3 * * 6"  # Saturdays.
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        include:
          - target: release-check
          - target: soak
            parts: new-seeds
          - target: mutants
            names: --tests  # All of them, without the simulator.
          - target: mutants
            names: --draw 250  # With the simulator, all might exceed the six hours of a job.
          - target: test-newest
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:  # As in ci.yaml.
      image: python:3.11-bookworm
      options: --init --privileged
    env:
      PARTS: ${{ matrix.parts }}
      NAMES: ${{ matrix.names }}
      GIT_CONFIG_COUNT: 1
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - if: matrix.target == 'release-check'  # Its part ordinary-loads builds a Go program. Debian's Go is too old.
        uses: actions/setup-go@v6
        with:
          go-version-file: benchmarks/load/go.mod
          cache: false
      - if: matrix.target == 'release-check'
        uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: .ci/run ${{ matrix.target }}
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: logs-${{ matrix.target }}
          path: build/soak  # The logs have the commands that repeat the drawn seeds.
          if-no-files-found: ignore

  macos:
    runs-on: macos-15
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: make demo PYTHON=python

  windows:  # Windows itself, with the README's commands. The release check runs the same tests under Wine.
    runs-on: windows-2025
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: python -m pip install uv
      - run: uv run ostraka demo
      - run: uv run pytest tests/windows tests/system

  windows-without-uv:  # The commands of platforms.md.
    runs-on: windows-2025
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: py -m venv .venv
      - run: .venv\Scripts\python -m pip install --upgrade pip
      - run: .venv\Scripts\python -m pip install --editable . --group dev
      - run: .venv\Scripts\ostraka demo
      - run: .venv\Scripts\pytest tests/windows tests/system
