"""The playground's web dashboard, which shows a cluster and injects faults into it.

``server`` serves the browser. ``picture`` collects the state of the members. ``load`` generates writes and verifies the
acknowledged ones. ``faults`` kills processes and stalls disks. None of this work runs unless the dashboard is open in a
browser.
"""
