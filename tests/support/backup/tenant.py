"""Runs `raftkv history`, `diff` and `revert` on a prefix of their own."""

from __future__ import annotations

import json
import uuid

from raftkv_node import cli
from raftkv_node.pb import rpc_pb2


class Tenant:
    """A new prefix, and a user who may access no keys outside `/shop/`."""

    def __init__(self, client, directory, capsys):
        self.client, self._capsys = client, capsys
        self.prefix = f"/shop/{uuid.uuid4().hex[:8]}/"
        self.range = {"key": self.prefix.encode(), "range_end": self.prefix[:-1].encode() + b"0"}
        (directory / "password").write_text("pw")
        self.flags = [f"--endpoints={client.member.endpoint}", "--user=shop", f"--password-file={directory}/password"]
        self.plan = directory / "my plan"
        self.apply = ("--apply", f"--plan={self.plan}")

    def put(self, name, value=b"old", lease=0):
        request = rpc_pb2.PutRequest(key=self.prefix.encode() + name, value=value, lease=lease)
        return self.client.kv.Put(request).header.revision

    def fill(self, count):
        for start in range(0, count, 100):
            keys = (self.prefix.encode() + b"%04d" % number for number in range(start, min(count, start + 100)))
            puts = [{"request_put": {"key": key, "value": b"old"}} for key in keys]
            revision = self.client.kv.Txn(rpc_pb2.TxnRequest(success=puts)).header.revision
        return revision

    def delete(self, name=None):
        keys = self.range if name is None else {"key": self.prefix.encode() + name}
        return self.client.kv.DeleteRange(rpc_pb2.DeleteRangeRequest(**keys)).header.revision

    def records(self):
        return self.client.kv.Range(rpc_pb2.RangeRequest(**self.range)).kvs

    def state(self):
        return {found.key[len(self.prefix) :]: found.value for found in self.records()}

    def run(self, command, *arguments, code=0, name=None):
        self._capsys.readouterr()
        names = name if isinstance(name, list) else [self.prefix if name is None else str(name)]
        result = cli.main([*command.split(), *names, *self.flags, *arguments])
        out, err = self._capsys.readouterr()
        assert result == code, out + err
        return json.loads(out) if "--json" in arguments else out + err

    def save(self, path, *more):
        self.run("snapshot save", "--user=root", *more, name=path)
        return f"--from={path}"
