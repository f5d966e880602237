# Runs the checks that every change must pass.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

# A new push to a pull request cancels the run of the previous one.
concurrency:
  group: ci-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: true

jobs:
  checks:
    uses: ./.github/workflows/debian.yml
    with:
      command: .ci/run
      keeps-build: true
