description: No filters. Every clip is kept as it is.
rules: {}
on_error: drop
