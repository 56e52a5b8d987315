"""The dashboard: a web page on which thresholds are chosen, looked at, saved and exported.

registry.py   the datasets and runs that are shown, by name
datasets.py   one of them: a `Clips` and what pages ask of it
view.py       what a page shows, as a link says it
files.py      clips by HTTP range out of the media tars, thumbnails, downloads
figures.css.j2, page.css.j2 and the templates of `pipelines.report.figures` draw; NiceGUI (on FastAPI) carries the rest
_browse_*.py, _browser.py, _corrections.py, _scoring.py and browse*.j2   Browse, in plain HTML and JSON
decide_page.py, statistics_page.py, clip_page.py, compare_page.py, errors_page.py, live_page.py   one page each
export_page/, shards_page/, run_page/   one page each, written as Browse is
export_dialog.py   an export that a person watches and can end
proxy.py      the public URL behind a reverse proxy, and the host names that are answered
server.py     puts them together; `clipmill dashboard` runs it, a service mounts it
"""
