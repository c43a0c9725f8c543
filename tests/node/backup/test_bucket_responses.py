"""A restore from a bucket whose responses are not listings, or whose files are in an archival storage class."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from raftkv_node import cli

pytestmark = pytest.mark.slow

DATE = "Fri, 08 Jan 2027 10:00:00 GMT"
FILE = "<Contents><Key>demo/{}</Key><Size>9</Size><LastModified>2027-01-08T10:00:00Z</LastModified></Contents>"


def listing(content="", is_truncated="false"):
    return f"<ListBucketResult><Name>b</Name><IsTruncated>{is_truncated}</IsTruncated>{content}</ListBucketResult>"


def listings_only(body):
    return lambda _, path: (200, body, {}) if "list-type" in path else (404, "", {})


@pytest.fixture
def restore(tmp_path, monkeypatch, capsys):
    """Returns a function that restores from a server on loopback, and returns the exit code and the messages."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            status, body, headers = server.respond(self.command, self.path)
            self.send_response(status)
            for name, value in {"Content-Length": str(len(body)), **headers}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body.encode() if self.command == "GET" else b"")

        do_HEAD = do_GET

        def log_message(self, *_):
            pass

    def run(respond):
        server.respond = respond
        place = f"s3://b/demo?endpoint=http://127.0.0.1:{server.server_port}&style=path"
        flags = ["--namespace=shop", "--cluster-name=demo", "--allow-empty", f"--data-dir={tmp_path}/data"]
        code = cli.main(["snapshot", "restore", place, *flags])
        assert (tmp_path / "data").exists() == (not code)
        return code, capsys.readouterr().err

    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, "test")
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield run
        server.shutdown()


@pytest.mark.parametrize(
    "body",
    [
        "",
        "<html><body>Log in</body></html>",
        "<ListAllMyBucketsResult><Buckets><Bucket><Name>b</Name></Bucket></Buckets></ListAllMyBucketsResult>",
        listing(is_truncated="true"),
    ],
)
def test_a_response_that_is_not_a_listing_never_counts_as_empty(restore, body):
    code, message = restore(listings_only(body))
    assert code == 70 and "check that the endpoint is the S3 API" in message
    assert restore(lambda *_: (200, body, {}))[0] == 75, "the response is taken for a damaged archive.json"


def test_an_empty_listing_counts_as_empty(restore):
    assert restore(listings_only(listing()))[0] == 0


def test_a_file_in_glacier_is_named_with_the_cause(restore):
    def respond(method, path):
        if path.endswith("/old.db.owner.json"):
            error = "<Error><Code>InvalidObjectState</Code><Message>Not valid for the storage class</Message></Error>"
            return (200, "123456789", {"Last-Modified": DATE}) if method == "HEAD" else (403, error, {})
        return listings_only(listing(FILE.format("old.db") + FILE.format("old.db.owner.json")))(method, path)

    code, message = restore(respond)
    assert code == 70 and "s3://b/demo/old.db.owner.json: the file is in an archival storage class" in message
    assert "credentials" not in message
