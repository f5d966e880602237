version: 2

updates:
  - package-ecosystem: cargo
    directory: /
    schedule:
      interval: monthly
    # A malicious or broken release is usually withdrawn within days.
    cooldown:
      default-days: 7
    # Cargo.lock also pins the dependencies of our dependencies.
    allow:
      - dependency-type: all
    # Compatible updates share one pull request, because each one compiles everything again.
    groups:
      compatible:
        update-types: [minor, patch]
    # These are updated by hand; see "Dependencies" in CONTRIBUTING.md.
    ignore:
      - dependency-name: openraft*
      - dependency-name: rocksdb
      - dependency-name: librocksdb-sys

  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
    groups:
      actions:
        patterns: ["*"]
