# The checks of .ci/run, split into parallel jobs, and govulncheck.
name: ci
on:
  push:
    branches: [main]
  pull_request:
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}
permissions:
  contents: read
jobs:
  static:
    name: ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        target: [lint, install-check, test-race, vulncheck]
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # pins name earlier commits
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          check-latest: true # govulncheck also reports the standard library
          cache-dependency-path: "**/go.sum"
      - run: make ${{ matrix.target }}
  test:
    name: ${{ matrix.backend }}
    strategy:
      fail-fast: false
      matrix:
        backend: [rabbit, pulsar, kafka, postgres, mysql, mariadb, sqlite, shared]
    uses: ./.github/workflows/backend.yml
    with:
      target: test
      backend: ${{ matrix.backend }}
