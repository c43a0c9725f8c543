"""Checks that nothing grows or expires with age."""
