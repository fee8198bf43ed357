"""manual.py FOLDER: writes the manual there, with links that work without a checkout."""

import re
import sys
from functools import partial
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGES = ROOT / "src/docs"
# These files are installed in share/raftcache, and the pages in share/doc/raftcache/manual.
INSTALLED = {"tools/dist/alerts.yml", "tools/dist/grafana.json"}
UPWARD_LINK = re.compile(r"!?\[([^\]]*)\]\((\.\./[^)#]*)[^)]*\)")


def installed_link(page: Path, link: re.Match[str]) -> str:
    path = (page.parent / link[2]).resolve()
    if path.is_relative_to(PAGES):
        return link[0]

    text, target = link[1], path.relative_to(ROOT)
    if str(target) in INSTALLED:
        to_manual = "../" * len(page.parent.relative_to(PAGES).parts)
        return f"[{text}]({to_manual}../../../raftcache/{target.name})"
    return text if text == str(target) else f"{text} (`{target}` in the source)"


folder = Path(sys.argv[1])
folder.mkdir(parents=True)
for source in PAGES.rglob("*.md"):
    copy = folder / source.relative_to(PAGES)
    copy.parent.mkdir(parents=True, exist_ok=True)
    copy.write_text(UPWARD_LINK.sub(partial(installed_link, source), source.read_text()))
