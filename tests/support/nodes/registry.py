"""A registry that serves the images in a directory. As a program, it takes the directory and its address."""

import hashlib
import http.server
import json
import os
import platform
import sys
import uuid
from collections.abc import Mapping, Sequence
from pathlib import Path

HOST = "registry.test"
PORT = 5000
_MANIFEST = "application/vnd.oci.image.manifest.v1+json"


def push(directory: Path, name: str, layers: Sequence[Path], config: Mapping[str, object]) -> str:
    """Add an image, and return its reference. Its tag depends on its content. `layers` are uncompressed tar files."""
    directory.mkdir(exist_ok=True)

    def store(kind: str, content: bytes) -> dict[str, object]:
        digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
        if not (directory / digest).exists():
            # Another test may push the same content at the same time.
            scratch = directory / uuid.uuid4().hex
            scratch.write_bytes(content)
            scratch.rename(directory / digest)
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": digest, "size": len(content)}

    stored = [store("layer.v1.tar", layer.read_bytes()) for layer in layers]
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
    files = {"type": "layers", "diff_ids": [layer["digest"] for layer in stored]}
    settings = json.dumps({"os": "linux", "architecture": architecture, "config": config, "rootfs": files})
    manifest = {"schemaVersion": 2, "mediaType": _MANIFEST, "layers": stored}
    manifest["config"] = store("config.v1+json", settings.encode())
    digest = str(store("manifest.v1+json", json.dumps(manifest).encode())["digest"])
    tag = f"v{digest[-12:]}"
    if not (directory / tag).exists():
        (directory / tag).symlink_to(digest)
    return f"{HOST}/{name}:{tag}"


class _Handler(http.server.SimpleHTTPRequestHandler):
    """Serves /v2/NAME/manifests/TAG and /v2/NAME/blobs/DIGEST of the OCI distribution specification."""

    def translate_path(self, path: str) -> str:
        return os.path.basename(path.partition("?")[0])

    def guess_type(self, path: object) -> str:
        return _MANIFEST if "/manifests/" in self.path else "application/octet-stream"


if __name__ == "__main__":
    os.chdir(sys.argv[1])
    http.server.ThreadingHTTPServer((sys.argv[2], PORT), _Handler).serve_forever()
