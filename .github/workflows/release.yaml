# Builds the files of a release as artifacts of the run. It publishes nothing: see RELEASING.md.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  tag:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - run: make check-tag TAG="$GITHUB_REF_NAME"

  test:
    needs: tag
    uses: ./.github/workflows/nightly.yaml

  wheels:
    needs: test
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14"]
        machine: [x86_64, aarch64]
    runs-on: ${{ matrix.machine == 'aarch64' && 'ubuntu-24.04-arm' || 'ubuntu-24.04' }}
    env:
      AUDITWHEEL_PLAT: manylinux_2_17_${{ matrix.machine }}  # The build fails if it needs a newer glibc.
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: make compiled-wheel PYTHON=python
      - uses: actions/upload-artifact@v6
        with:
          name: wheel-${{ matrix.python }}-${{ matrix.machine }}
          path: dist/*.whl
          if-no-files-found: error

  files:
    needs: test
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: make sdist pure-wheel chart site image PYTHON=python
      - uses: actions/upload-artifact@v6
        with:
          name: files
          path: |
            dist
            build/site
          if-no-files-found: error
