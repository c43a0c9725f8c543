"""Does the product work when it is installed and operated as the manual describes?"""
