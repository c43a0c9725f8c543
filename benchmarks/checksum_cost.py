"""An alias of `make bench ROWS=checksums`. The manual of 0.4.0 gives this module as a command."""

from benchmarks.compare_with_etcd import run_alias

if __name__ == "__main__":
    run_alias("--rows=checksums", "--rounds=5")
