"""`make test-dax`: power cuts in a virtual machine with a DAX file system."""
