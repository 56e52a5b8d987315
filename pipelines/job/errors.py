"""The two ways in which a job ends early."""


class Refused(Exception):
    """The job cannot run as asked. The message is one line: what is wrong and the way out."""


class JobFailed(Exception):
    """The job cannot go on, though it can be continued later. One line for a person."""
