"""Rules that add, remove, replace and relocate members, and the safety check before a member is stopped."""
