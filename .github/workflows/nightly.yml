# The extended tests with the race detector, the long suite, and the extended tests with the newest dependencies.
name: nightly
on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  check:
    name: ${{ matrix.backend }}
    strategy:
      fail-fast: false
      matrix:
        backend: [rabbit, pulsar, kafka, postgres, mysql, mariadb, sqlite, shared]
    uses: ./.github/workflows/backend.yml
    with:
      target: check
      backend: ${{ matrix.backend }}
  test-all:
    name: ${{ matrix.backend }}, long suite
    strategy:
      fail-fast: false
      matrix:
        backend: [rabbit, pulsar, kafka, postgres, mysql, mariadb, sqlite, shared, soak]
    uses: ./.github/workflows/backend.yml
    with:
      target: test-all
      backend: ${{ matrix.backend }}
  test-latest:
    name: ${{ matrix.backend }} with the newest dependencies
    strategy:
      fail-fast: false
      matrix:
        backend: [rabbit, pulsar, kafka, postgres, mysql, sqlite, shared]
    uses: ./.github/workflows/backend.yml
    with:
      target: test-latest
      backend: ${{ matrix.backend }}
