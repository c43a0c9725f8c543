"""The LMDB backend, which makes applied changes durable.

`database` commits queued changes (`chunk`) at the rate set by `pacing`. `snapshot` streams a backend to another member,
and `install` replaces a backend with a snapshot. `defragment` replaces its file with a smaller copy. `prefix_metrics`
counts stored bytes per monitored key prefix.
"""
