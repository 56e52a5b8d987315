"""The two ways in which a job ends early."""

from curation.url_secrets import PublicError


class Refused(PublicError):
    """The job cannot run as asked. The message is one line: what is wrong and the way out."""


class JobFailed(PublicError):
    """The job has stopped, and can be resumed later. One line for a person."""
