"""Backup storage in a directory or in an S3-compatible store. Callers name a location with one string, a `place`.

    /var/backups/raftkv/today.db            a local file
    s3://bucket/raftkv/today.db             an object in a bucket
    s3://bucket/raftkv?endpoint=https://s3.example.com&ca=/etc/ssl/own.pem

`open_storage` returns the `Storage` for a directory or prefix. `upload` and `downloaded` transfer a single file, and
also accept local paths. A file appears under its name only when it is complete.
"""
