"""``raftkv bench log-buffer``: compares disk mode with a log buffer, on local members in the user's directories.

:mod:`options` defines the flags, :mod:`directories` checks the directories, :mod:`measure` runs the clusters,
:mod:`report` derives the verdict, and :mod:`command` connects them. ``make bench-plots`` also uses :mod:`measure`.
"""
