"""The two ways in which a job ends early."""

from curation.url_secrets import PublicError


class Refused(PublicError):
    """The job cannot run as asked. The message is one line: what is wrong and the way out."""


class JobFailed(PublicError):
    """The job cannot go on, though it can be continued later. One line for a person."""
