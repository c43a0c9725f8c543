"""The combined test: whole nodes with drawn configurations, under a load that uses most of the API.

| module | responsibility |
| --- | --- |
| `configuration` | draws the faults, the features and each member's settings from a seed |
| `memory_pressure` | lets the index fill the memory limit, and checks the alarm |
| `scale` | divides all byte limits, replaces the clocks, and measures memory |
| `engine`, `node` | run the production event loop without sockets or threads |
| `calls`, `load` | the clients |
| `model`, `responses`, `watches` | the expected results, and the errors that a fault or a limit explains |
| `world` | injects slow and full volumes, and checks availability and lease expiry |
| `host_resets` | resets all connections of one member, and checks that the leader stays |
| `permanent_faults` | heals only one majority, and checks that it serves |
"""
