"""Tests of what is shipped: wheels, deployment files, web pages, and the support for other systems.

Depending on the folder, they need a C compiler, a package index, Docker, Helm, Prometheus, systemd or Chromium.
"""
