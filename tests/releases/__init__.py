"""Do the data, programs and clusters of earlier releases keep working?"""
