"""Keeps a full volume from becoming an outage (D25 to D27).

`meter` measures the volumes, `budget` divides their space, `gate` admits writes and entries within that budget, and
`monitor` connects them to leadership and to the NOSPACE alarm.
"""
