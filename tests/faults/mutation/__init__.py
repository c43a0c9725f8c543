"""`make mutate`: checks that the tests fail when a guard is disabled."""
