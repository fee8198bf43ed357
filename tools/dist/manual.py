"""manual.py FOLDER: writes the manual there, with links that work without a checkout."""

import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGES = ROOT / "src/docs"
# These files are installed in share/raftcache, and the pages in share/doc/raftcache/manual.
INSTALLED = {"tools/dist/alerts.yml", "tools/dist/grafana.json"}


def installed_link(link: re.Match[str]) -> str:
    text, target = link[1], (PAGES / link[2]).resolve().relative_to(ROOT)
    if str(target) in INSTALLED:
        return f"[{text}](../../../raftcache/{target.name})"
    return text if text == str(target) else f"{text} (`{target}` in the source)"


folder = Path(sys.argv[1])
folder.mkdir(parents=True)
for page in PAGES.glob("*.md"):
    outside = r"!?\[([^\]]*)\]\((\.\./[^)#]*)[^)]*\)"
    (folder / page.name).write_text(re.sub(outside, installed_link, page.read_text()))
