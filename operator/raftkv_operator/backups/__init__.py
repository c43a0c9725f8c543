"""Backups as custom resources: a ``RaftKVBackup`` is one file, and a ``RaftKVBackupSchedule`` creates and expires them.

The operator never touches a file. A pod with the node's image runs ``raftkv snapshot`` and reports the result in its
termination message. Decisions are pure functions from the observed state to a status and one action:

=============  ========================================================================
``backup``     takes a backup, or verifies the file of a backup that was applied again
``record``     annotations that tie a backup to its file when the status is lost
``removal``    deletes the file of a deleted backup, in bounded time
``attempt``    the observed state of a backup, and the pod handling that the above share
``schedule``   decides which backup is due and whether the schedule is Ready
``retention``  decides which backup expires
``archiving``  the archive's Deployment, its progress and the restore drill
=============  ========================================================================

``earlier_files`` searches a schedule's directory for the files of an earlier cluster with the same name.
``reconciler`` reads the state and performs the action, ``probe`` queries an archiver, and ``watches`` connects kopf.
A cluster's loop calls nothing here and does not select these pods, so a failing backup does not affect a cluster.
"""
