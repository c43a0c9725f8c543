version: 2
updates:
  - package-ecosystem: github-actions
    directory: /
    schedule: {interval: monthly}
    groups:
      actions: {patterns: ["*"]}

  - package-ecosystem: cargo
    directory: /node/native
    schedule: {interval: weekly}
    groups:
      crates:
        update-types: [minor, patch]
        # The bundled C library gets its own pull request, because cargo audit does not know its advisories.
        exclude-patterns: [libnghttp2-sys]

  # Dependabot reads pyproject.toml, but not requirements*.lock. It therefore only proposes to raise an upper bound.
  # Complete its pull request with `make lock PACKAGE=NAME`. audit.yaml checks the locked versions.
  - package-ecosystem: pip
    directories: [/, /client, /operator]
    schedule: {interval: weekly}
    versioning-strategy: increase-if-necessary
