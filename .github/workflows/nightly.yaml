# All tiers of tests. A change runs only the cheaper ones: see CONTRIBUTING.md.
name: Nightly

on:
  schedule:
    - cron: "47 1 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:  # As in ci.yaml.
      image: python:3.11-bookworm
      options: --init --privileged
    env:
      GIT_CONFIG_COUNT: 1
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: .ci/run test-all
