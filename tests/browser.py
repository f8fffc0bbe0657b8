"""Opens the manual's site in Chromium, and checks that an operator gets from an error message to the runbook.

usage: browser.py INDEX.html
"""

import os
import re
import shutil
import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

from selenium import webdriver
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.by import By
from selenium.webdriver.support.wait import WebDriverWait

# `vipctl status` prints this in an outage (docs/TUTORIAL.md).
MESSAGE = "no majority: the routes stay as they are"


class Page(HTMLParser):
    def __init__(self, path: Path) -> None:
        super().__init__()
        self.ids: set[str] = set()
        self.links: list[str] = []
        self.feed(path.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.ids |= {value for name, value in attrs if name == "id" and value}
        self.links += [value for name, value in attrs if name in ("href", "src") and value]


def check_links(site: Path) -> None:
    pages = {path: Page(path) for path in site.rglob("*.html") if path.name not in ("404.html", "print.html")}
    assert len(pages) > 40, pages.keys()
    broken = []
    for path, page in pages.items():
        for link in (link for link in map(urlsplit, page.links) if not link.scheme):
            target = (path.parent / unquote(link.path)).resolve() if link.path else path
            if not target.exists() or (link.fragment and target in pages and link.fragment not in pages[target].ids):
                broken.append(f"{path}: {link.geturl()}")
    assert not broken, "\n".join(broken)


def check_search(index: Path) -> None:
    options = webdriver.ChromeOptions()
    for flag in ("--headless", "--disable-gpu", "--disable-background-networking", "--window-size=1280,900"):
        options.add_argument(flag)
    if os.geteuid() == 0:
        options.add_argument("--no-sandbox")
    with webdriver.Chrome(service=Service(shutil.which("chromedriver")), options=options) as browser:
        wait = WebDriverWait(browser, 30)
        browser.get(index.as_uri())
        assert browser.find_element(By.CSS_SELECTOR, "nav.sidebar").find_element(By.LINK_TEXT, "In an incident").is_displayed()
        browser.find_element(By.ID, "mdbook-search-toggle").click()
        bar = wait.until(lambda _: (found := browser.find_element(By.ID, "mdbook-searchbar")).is_displayed() and found)
        bar.send_keys(MESSAGE)
        wait.until(lambda _: MESSAGE in browser.find_element(By.ID, "mdbook-searchresults-header").text)
        results = browser.find_elements(By.CSS_SELECTOR, "#mdbook-searchresults a")[:3]
        runbook = [result for result in results if re.search("RUNBOOK.html.*#no-quorum$", result.get_attribute("href"))]
        assert runbook, [result.text for result in results]
        runbook[0].click()
        wait.until(lambda _: "RUNBOOK.html" in browser.current_url)
        assert browser.find_element(By.ID, "no-quorum").is_displayed()


index = Path(sys.argv[1]).resolve()
check_links(index.parent)
check_search(index)
print("the site's links work, and its search leads to the runbook")
