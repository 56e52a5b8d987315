"""Code that only released names still need. Nothing else imports it; curation/moved.py leads here."""
