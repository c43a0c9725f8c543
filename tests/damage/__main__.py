"""`make damage`."""

import sys

from tests.damage.campaign import main

sys.exit(main())
