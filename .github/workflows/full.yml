# Everything that a release needs, each week, so that no test goes stale between releases.
# Each job runs `.ci/run --full PART`, which also runs on a laptop. This has not run on GitHub yet.
name: full

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  part:
    strategy:
      fail-fast: false
      matrix:
        part: [demo, tests, check, sdk, slow, coverage, stories, add-ons, image, lowest, readme, mutants, soak]
    uses: ./.github/workflows/gate.yml
    with:
      part: ${{ matrix.part }}
