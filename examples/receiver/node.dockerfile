# The lines to put after your own FROM and WORKDIR.
# Without vendor/hourhand, `npm ci` would leave out the hourhand-receiver command.
COPY package*.json ./
COPY vendor/hourhand vendor/hourhand
RUN npm ci
COPY . .
ENV HOURHAND_HARD_LIMIT=10m
CMD ["node_modules/.bin/hourhand-receiver", "jobs.js", "--listen", "0.0.0.0:7677"]
