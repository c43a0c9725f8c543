"""Compatibility with the data and the public interface of earlier releases."""
