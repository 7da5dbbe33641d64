# The lines to put after your own FROM and WORKDIR.
# requirements.txt needs the line ./vendor/hourhand, and pip fails unless that directory is copied first.
COPY requirements.txt ./
COPY vendor/hourhand vendor/hourhand
RUN pip install -r requirements.txt
COPY . .
ENV HOURHAND_HARD_LIMIT=10m
CMD ["python", "manage.py", "hourhand_serve", "--listen", "0.0.0.0:7677"]
