# Checks and builds the commit of a tag such as v1.2.3, and attaches the files to a draft release. A maintainer publishes the draft.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  checks:
    uses: ./.github/workflows/debian.yml
    with:
      command: .ci/run

  build:
    uses: ./.github/workflows/debian.yml
    with:
      command: |
        grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml || { echo "the tag is not the version in Cargo.toml" >&2 && exit 1; }
        scripts/release target/output
      artifact: target/output

  draft:
    needs: [checks, build]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          name: output
          path: output
      - name: Create the draft, with the first section of the changelog as its notes
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk '/^## / {section++; next} section == 1' CHANGELOG.md >notes.md
          gh release create "$GITHUB_REF_NAME" output/* --draft --verify-tag --title "Holdfast ${GITHUB_REF_NAME#v}" --notes-file notes.md
