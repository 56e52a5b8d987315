"""`clipmill serve`: many jobs on a Ray cluster, over HTTP, with the dashboard.

    record.py    what the service writes down about a job, in its dataset directory
    queue.py     whose turn it is
    jobs.py      the jobs: submit, watch, cancel, resume, delete; a thread that keeps them going
      _admission.py, _store.py, _scheduler.py, _logs.py    its parts: checks, records, attempts on Ray, their output
      _job_list.py, _samples.py                            what is known of a job; the checks of a run's samples
    runs.py      the checks of a training run, with _trainer.py; run_progress.py says how far it is
    tally.py     what a dataset holds so far, in numbers
    uploads.py   videos that are sent to a job
    tokens.py    who may do what
    auth.py      which requests are let in
    ownership.py who may change which job
    routes.py    the HTTP interface, with run_routes.py, sample_routes.py and upload_routes.py
    pages.py     the page Jobs; train_page.py and starting_models.py fill in Train, and login.py has the log-in
    app.py       all of it as one application
    client.py    what the command line says to it

The service has no database: a job is its dataset directory and what Ray says of it.
"""
