version: 2
updates:
  - package-ecosystem: cargo
    directories: ["/", "/tests/fuzz"]
    schedule:
      interval: monthly
    groups:
      compatible:
        update-types: [minor, patch]
    ignore:
      # The fence relies on details of the pinned version (docs/internals/FENCING.md).
      - dependency-name: "openraft*"
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
