"""Do the guarantees hold under faults and malformed input?"""
