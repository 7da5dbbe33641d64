"""A Django app with the tables of Hourhand, and a backend for `django.tasks`."""
