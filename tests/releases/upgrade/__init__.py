"""`make test-upgrade`: upgrades and rollbacks of released versions."""
