"""Programs that use one third-party library each, with its default settings. They run in that library's environment.

A probe connects with the Secret in the directory of its first argument. For each line of its input, it writes that line
to a key, reads the key, and waits for the watch event. It then prints `ok`, or one line with the error.
"""
