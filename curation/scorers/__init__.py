"""The built-in scorers, each beside its algorithm. `built_in.py` lists them.

The schema, the pools, the preflight and the score reference derive from that list, so every command imports the scorer
classes. They import decoders and models inside their methods only.
"""
