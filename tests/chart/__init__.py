"""Tests of the Helm chart and the alert rules."""
