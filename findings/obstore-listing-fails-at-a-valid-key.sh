#!/usr/bin/env bash
# obstore 0.12.1 fails a whole page of an S3 listing if one key has two slashes in a row, which S3 allows. It does not
# even yield the keys before that one. Its Rust library, object_store, does not accept such paths.
#
# In a shared bucket, one such key of another program breaks every recursive listing. List with a delimiter instead.
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
python3 -m venv "$directory/venv"
"$directory/venv/bin/pip" install --quiet --disable-pip-version-check obstore==0.12.1

diff - <(env -i "$directory/venv/bin/python" -c '
import http.server, threading
from obstore.store import S3Store

class Listing(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        rest = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>"
        contents = "".join(f"<Contents><Key>{key}</Key>{rest}</Contents>" for key in ("first", second))
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(f"<ListBucketResult>{contents}</ListBucketResult>".encode())

server = http.server.HTTPServer(("127.0.0.1", 0), Listing)
threading.Thread(target=server.serve_forever, daemon=True).start()
endpoint = f"http://127.0.0.1:{server.server_port}"
store = S3Store("bucket", endpoint=endpoint, skip_signature=True, client_options={"allow_http": True})
for second in ("logs/1", "logs//1"):
    try:
        print(second, next(store.list(chunk_size=1))[0]["path"])
    except Exception as error:
        print(second, type(error).__name__)
') <<'OUTPUT'
logs/1 first
logs//1 InvalidPathError
OUTPUT
echo "as described"
