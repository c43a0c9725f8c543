# Fails when a locked dependency has a known vulnerability. CONTRIBUTING.md explains how to update it.
name: Audit

on:
  schedule:
    - cron: "17 5 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: pip-audit
        run: make audit-python
      - name: cargo audit
        if: ${{ !cancelled() }}
        run: make audit-rust
