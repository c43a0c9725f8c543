"""`make chaos`: fault injection into real members under load."""
