# Runs one make target for one backend on a bare Debian. The Makefile installs the servers.
name: backend
on:
  workflow_call:
    inputs:
      target: { type: string, required: true }
      backend: { type: string, required: true }
permissions:
  contents: read
jobs:
  run:
    runs-on: ubuntu-latest
    container:
      image: debian:12
      options: --privileged # the chroots mount file systems in a private namespace
    timeout-minutes: 120
    env:
      SETTLE_DOCKER: "no"
      SETTLE_CACHE: /var/cache/settle
    steps:
      - name: Install build tools
        run: apt-get update && apt-get install -y --no-install-recommends bzip2 ca-certificates git make gcc libc6-dev procps
      - uses: actions/checkout@v7
      - name: Let root use the runner's checkout
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
          cache-dependency-path: "**/go.sum"
      - name: Install micromamba for the servers from conda-forge
        if: inputs.target == 'test-all'
        uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - uses: actions/cache@v6
        with:
          path: /var/cache/settle
          key: servers-${{ inputs.target }}-${{ inputs.backend }}-${{ hashFiles('scripts/services/**') }}
      - run: make ${{ inputs.target }} BACKEND=${{ inputs.backend }}
