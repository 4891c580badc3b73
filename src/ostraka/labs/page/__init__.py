"""A lab as a page. `runs` plays it, `document` makes the page, and `server` lets the learner act."""
