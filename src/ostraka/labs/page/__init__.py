"""A lab as a page. `runs` plays it, `document` makes the page, `live_run` takes actions, and `server` serves both."""
