"""The job that the workers of rq and Celery run."""

import os


def deliver(parcel: str) -> str:
    """Appends a line to a file, which counts the run even if the worker then exits."""
    with open(os.environ["DELIVERED"], "a") as delivered:
        delivered.write(f"{parcel}\n")
    return parcel
