-- What version 5 adds.

-- Tokens of the HTTP API. record: JSON that only the API reads.
CREATE TABLE tokens (
  ns     INTEGER NOT NULL,
  name   TEXT NOT NULL,
  record TEXT NOT NULL,
  PRIMARY KEY (ns, name)
) STRICT, WITHOUT ROWID;
