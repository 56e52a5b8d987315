"""How the network that judges cuts is taught: on films that a program puts together out of real shots.

python -m tests.networks.cuts.train FILMS        # a folder of films; an hour on one core
"""
