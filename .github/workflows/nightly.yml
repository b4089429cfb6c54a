# The long suite (every server version, crashes and long runs), and the tests of CI with the newest dependencies.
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
