# The long suite: every server version, crashes and long runs.
name: nightly
on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  test-all:
    name: ${{ matrix.backend }}
    strategy:
      fail-fast: false
      matrix:
        backend: [rabbit, pulsar, kafka, postgres, mysql, mariadb, sqlite, shared, soak]
    uses: ./.github/workflows/backend.yml
    with:
      target: test-all
      backend: ${{ matrix.backend }}
