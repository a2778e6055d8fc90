"""Renders the pictures in docs/images from running clusters (`python -m tests.packaging.ui.screenshots`)."""

import sys
from typing import Literal

from playwright.sync_api import Page, expect

from raftctl.kubernetes.encode import encode
from raftctl.kubernetes.objects import decode
from raftkv.lab.tour import SCENES
from raftkv.testing import Cluster
from raftkv.testing.workload import Recorder
from tests.packaging.ui.browser import (
    CHROMIUM,
    DEPLOYMENT,
    MISSING,
    OBJECTS,
    chromium,
    console,
    named,
    put_all,
    serving,
    tab,
)
from tests.packaging.ui.lab import play
from tests.support.paths import ROOT

type Scheme = Literal["light", "dark"]


def save(page: Page, name: str, scheme: Scheme = "light", *, whole: bool = True) -> None:
    page.emulate_media(color_scheme=scheme)
    page.mouse.move(0, 0)
    page.wait_for_timeout(500)
    page.screenshot(path=ROOT / f"docs/images/{name}.png", full_page=whole)
    print(f"docs/images/{name}.png", flush=True)


def show_scene(page: Page, title: str, members: int, name: str, scheme: Scheme) -> None:
    """Save the moment at which the second thing to look for happened."""
    with serving("raftkv", "lab", "--members", str(members)) as url:
        page.goto(url)
        page.wait_for_timeout(9000)
        scene = next(scene for scene in SCENES if scene.title == title)
        play(page, scene)
        page.wait_for_timeout(3000)
        page.locator(".steps button").nth(1).click()
        if scene.slow_motion:
            named(page, "button", "Inspect messages").click()
            page.get_by_role("button", name="AppendEntries entry").first.click()
        save(page, name, scheme)


def show_console(page: Page) -> None:
    with Cluster() as cluster, cluster.client() as client, console(cluster.endpoints) as url:
        put_all(client, OBJECTS.items())
        deployment = decode(OBJECTS[DEPLOYMENT])
        for replicas, image in ((3, "shop/web:1.4.2"), (5, "shop/web:1.5.0")):
            deployment["spec"]["replicas"] = replicas
            deployment["spec"]["template"]["spec"]["containers"][0]["image"] = image
            client.put(DEPLOYMENT, encode(deployment, OBJECTS[DEPLOYMENT]))
        page.goto(url + "#keys")
        page.get_by_role("treeitem", name="deployments/").click()
        named(page, "treeitem", "d").click()
        page.get_by_role("button", name="version 3").click()
        expect(named(page, "group", "Difference")).to_be_visible()
        save(page, "console-keys")
        with Recorder(cluster.endpoints):
            named(page, "link", "Overview").click()
            page.wait_for_timeout(20_000)
            save(page, "console-overview", "dark")


def show_diagnosis(page: Page) -> None:
    with Cluster() as cluster, cluster.client() as client, console(cluster.endpoints, "--command-timeout=5s") as url:
        for place, (key, value) in enumerate(OBJECTS.items(), 1):
            kind = key.split("/")[2]
            spaces = ["shop", "shop", "shop", "billing", "billing", "search"] * (120 // place**2)
            put_all(client, ((f"/registry/{kind}/{space}/{number}", value) for number, space in enumerate(spaces)))
        page.goto(url + "#space?prefix=/registry/")
        expect(page.get_by_role("table")).to_be_visible()
        save(page, "console-space", "dark", whole=False)
        full, dead = cluster.followers()
        cluster.full_disk(full)
        cluster.kill(dead)
        named(page, "link", "Doctor").click()
        expect(named(page, "region", "Findings")).to_be_visible()
        save(page, "console-doctor")


if __name__ == "__main__":
    if CHROMIUM is None:
        sys.exit(MISSING)
    with chromium() as browser, tab(browser, 1366, 660, device_scale_factor=1.5, reduced_motion="reduce") as window:
        show_scene(window, "One write", 3, "lab-write", "light")
        show_scene(window, "A stale leader returns", 3, "lab", "light")
        show_scene(window, "A split vote", 5, "lab-split-vote", "dark")
        show_scene(window, "A damaged disk", 3, "lab-repair", "light")
        show_console(window)
        show_diagnosis(window)
