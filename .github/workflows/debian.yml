# Runs a command in a checkout, as root on Debian 12. The other workflows call this one, so that they share one environment.
name: Debian 12

on:
  workflow_call:
    inputs:
      command:
        description: A command for bash
        type: string
        required: true
      keeps-build:
        description: Whether to keep the build directory of .ci/run for later runs
        type: boolean
        default: false
      artifact:
        description: A directory that the command fills, to upload as the artifact "output"
        type: string
        default: ""

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    container:
      image: rust:bookworm
      # Tests need FUSE and namespaces, and a first process that reaps the servers they kill. Simulations keep their files in /dev/shm.
      options: --privileged --init --shm-size 4g
      volumes:
        # Tests need a real file system here, not the container's overlay.
        - /tmp
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    env:
      HOLDFAST_CACHE: /var/cache/holdfast
      CARGO_INCREMENTAL: "0"
    defaults:
      run:
        shell: bash
    steps:
      - name: Make room for the builds by deleting the runner's SDKs
        run: find /unused -mindepth 2 -delete
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Trust the checkout, which belongs to the runner's user
        run: git config --system --add safe.directory '*'
      - name: Install the Rust version that Cargo.toml names
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
          rustup toolchain install "$version" --no-self-update --profile minimal --component clippy,rustfmt
          rustup default "$version"
      - name: Install Node.js for Azurite
        uses: actions/setup-node@v6
        with:
          node-version: 22
      - name: Install the programs without which tests are skipped or suites fail
        run: |
          apt-get -qq update
          DEBIAN_FRONTEND=noninteractive apt-get -qq install --no-install-recommends debootstrap e2fsprogs fuse3 procps strace systemd-container
          scripts/setup
          scripts/fetch-micromamba
      - if: inputs.keeps-build
        uses: actions/cache@v5
        with:
          path: ${{ env.HOLDFAST_CACHE }}/ci
          key: ci-${{ hashFiles('Cargo.lock', 'Cargo.toml') }}
      - name: Run the command
        env:
          COMMAND: ${{ inputs.command }}
        run: bash -euo pipefail -c "$COMMAND"
      - if: inputs.artifact != ''
        uses: actions/upload-artifact@v6
        with:
          name: output
          path: ${{ inputs.artifact }}
          if-no-files-found: error
