"""Builds the documentation as a site, with Sphinx (`make docs`).

The pages are the Markdown files of the repository, with their paths, so a link works both there and on the site.
"""
