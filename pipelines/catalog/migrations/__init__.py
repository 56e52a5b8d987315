"""The one home of what earlier releases stored differently."""
