name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        target: [test, check, test-medium, test-compiled]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: python:3.11-bookworm  # The script installs Debian's packages, as root.
      options: --init --privileged  # Some tests create network and mount namespaces.
    env:  # The checkout belongs to another user than root.
      GIT_CONFIG_COUNT: 1
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0  # The tests read earlier releases from the history.
          persist-credentials: false
      - run: .ci/run ${{ matrix.target }}
