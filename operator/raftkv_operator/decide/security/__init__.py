"""Rules for TLS, users and roles, credential Secrets and the NetworkPolicy."""
