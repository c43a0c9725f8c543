"""Development tools that the Makefile runs: test levels, generated files, and downloads of external binaries."""
