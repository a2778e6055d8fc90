"""Serves the public functions of a driver, one call at a time."""

import importlib
import sys
from xmlrpc.server import SimpleXMLRPCServer

name, host, port = sys.argv[1:]
driver = importlib.import_module(f"{__package__}.{name}")
with SimpleXMLRPCServer((host, int(port)), allow_none=True, logRequests=False) as server:
    server.register_instance(driver)
    server.serve_forever()
