"""`make fuzz`: fuzz targets for the parsers and the engine."""
