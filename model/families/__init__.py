"""What the trainer's engine needs of each model. They implement `model.training.family`, which imports none."""
