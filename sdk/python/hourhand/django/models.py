# pyright: basic
"""These models only make `flush` and `TransactionTestCase` empty the tables. The migration has the columns."""

from django.db import models


class _NoRows(models.Manager):
    """Keeps the rows out of `dumpdata`: a fixture must not enqueue jobs."""

    def get_queryset(self) -> models.QuerySet:
        return super().get_queryset().none()


class Outbox(models.Model):
    seq = models.BigIntegerField(primary_key=True)
    objects = _NoRows()


class Received(models.Model):
    id = models.CharField(primary_key=True, max_length=64)
    received_ms = models.BigIntegerField()
