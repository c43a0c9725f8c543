"""Where backups are kept: a folder, or S3-compatible storage. To the rest a place is one text.

    /var/backups/raftkv/today.db            a file
    s3://bucket/raftkv/today.db             the same in a bucket
    s3://bucket/raftkv?endpoint=https://s3.example.com&ca=/etc/ssl/own.pem

`open_storage` gives the `Storage` of a folder or prefix; `upload` and `downloaded` bring one file there and back, and
take local paths as they are. What is being written has not its name yet: a file that is there is whole.
"""

from .folder import make_folder
from .places import check_file, downloaded, is_remote, open_storage, remove, split_file, upload
from .storage import NotStored, Storage, StorageError, Stored

__all__ = [
    "NotStored",
    "Storage",
    "StorageError",
    "Stored",
    "check_file",
    "downloaded",
    "is_remote",
    "make_folder",
    "open_storage",
    "remove",
    "split_file",
    "upload",
]
