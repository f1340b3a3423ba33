# The gate on GitHub Actions. All steps of the gate are in .ci/run, which also runs on a laptop.
name: gate

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
  workflow_call: # full.yml runs its parts with the same set-up
    inputs:
      part:
        type: string
        required: true

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.part && 360 || 45 }}
    # The image has the Python of the pins. As root, .ci/run gets the programs that tests need.
    container:
      image: python:3.15-slim-bookworm
      # --init reaps the orphans of the processes that tests kill. Without --privileged, the tests
      # that create namespaces or mount file systems cannot run.
      options: --init --privileged
    steps:
      # Without git, the next step would download only the files.
      - name: Install git
        run: |
          apt-get update -qq
          apt-get install -qq -y --no-install-recommends bzip2 ca-certificates git
          git config --global --add safe.directory '*'
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # tests check out earlier releases, and are skipped without them
          persist-credentials: false
      # The gate takes Node.js and Go from conda-forge.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: .ci/run ${PART:+--full "$PART"}
        env:
          PART: ${{ inputs.part }}
