import os

DATABASES = {"default": {"ENGINE": "forebay.django", "FOREBAY": os.environ["FOREBAY_URL"], "NAME": "shop"}}
