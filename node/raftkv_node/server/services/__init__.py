"""The services that clients, the operator and monitoring systems call, with one module per service."""
