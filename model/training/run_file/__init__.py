"""The run file: its keys, the paper's presets, and the recipe that writes one."""
