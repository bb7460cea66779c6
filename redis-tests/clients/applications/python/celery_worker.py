"""The Celery application of `celery_tasks.py`, which also starts its worker."""

import os

import parcels
from celery import Celery

app = Celery(broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])
app.conf.broker_transport_options = {"visibility_timeout": 10}
deliver = app.task(parcels.deliver)
