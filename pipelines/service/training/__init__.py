"""Training runs and their samples: checks, routes and the page Train."""
