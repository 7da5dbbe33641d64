"""CSV, JSON, XML, mail, URLs, encodings, compression and files."""

import base64
import bz2
import configparser
import csv
import gzip
import io
import ipaddress
import json
import lzma
import mimetypes
import pickle
import sqlite3
import struct
import tarfile
import tempfile
import xml.etree.ElementTree as ET
import zipfile
import zlib
from email import message_from_string, policy
from email.message import EmailMessage
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import parse_qs, quote, urlencode, urljoin, urlsplit
from xml.dom import minidom


def write_csv() -> object:
    out = io.StringIO()
    csv.writer(out).writerows([["Ada, Inc", 'say "hi"', 1.5, None]])
    return out.getvalue()


def read_csv() -> object:
    text = b'\xef\xbb\xbfid;name\n1;"Doe; J"\n2;Zo\xc3\xab\n'.decode("utf-8-sig")
    return list(csv.DictReader(io.StringIO(text), dialect=csv.Sniffer().sniff(text)))


def canonical_json() -> object:
    return json.dumps({"b": [1.0, 2**64], "a": "é😀", "c": Path("x")}, sort_keys=True, indent=1, default=str)


def bad_json() -> object:
    try:
        return json.loads('{"a":\n nope}')
    except json.JSONDecodeError as error:
        return [error.msg, error.lineno, error.colno]


def read_xml() -> object:
    feed = ET.fromstring('<feed xmlns="urn:a"><entry id="1">A &amp; B</entry></feed>')
    return [(entry.attrib, entry.text) for entry in feed.findall("a:entry", {"a": "urn:a"})]


def write_xml() -> object:
    root = ET.Element("invoice", id="7")
    ET.SubElement(root, "to").text = "Zoë <z>"
    return minidom.parseString(ET.tostring(root, encoding="utf-8")).toprettyxml()


def page_links() -> object:
    links = []

    class Links(HTMLParser):
        def handle_starttag(self, tag, attrs):
            links.append([tag, dict(attrs)])

    Links().feed('<p><A HREF="/a?x=1&amp;y=2">a</a>')
    return links


def read_ini() -> object:
    config = configparser.ConfigParser()
    config.read_string("[db]\nhost=a\nurl=%(host)s:1\nssl=yes")
    return [config["db"]["url"], config.getboolean("db", "ssl")]


def write_mail() -> object:
    mail = EmailMessage()
    mail["Subject"], mail["To"] = "Reçu", "Ada <ada@example.com>"
    mail.set_content("Thanks")
    mail.add_attachment(b"%PDF", maintype="application", subtype="pdf", filename="r.pdf")
    mail.set_boundary("B")
    return mail.as_string()


def read_mail() -> object:
    mail = message_from_string("Subject: =?iso-8859-1?q?caf=E9?=\nFrom: Ada <a@b.co>\n\nhi", policy=policy.default)
    return [mail["subject"], mail["from"].addresses[0].domain, mail.get_content()]


def url_parts() -> object:
    url = urlsplit("https://me:pw@Example.com:8443/a?x=1&x=%C3%A9#top")
    return [url.hostname, url.port, parse_qs(url.query)]


def build_url() -> object:
    return (
        urljoin("https://example.com/api/v1/", "../" + quote("a b/é"))
        + "?"
        + urlencode({"id": [1, 2], "q": "a&b"}, doseq=True)
    )


def international_host() -> object:
    return "Bücher.example".encode("idna").decode()


def allowed_addresses() -> object:
    return [
        ipaddress.ip_address("192.0.2.7") in ipaddress.ip_network("192.0.2.0/24"),
        ipaddress.ip_address("2001:db8::1").exploded,
    ]


def content_types() -> object:
    return [mimetypes.guess_type(name) for name in ("a.pdf", "a.csv", "a.tar.gz")]


def base_encodings() -> object:
    return [
        encode(b"\xfb\xffhi").decode()
        for encode in (base64.b64encode, base64.urlsafe_b64encode, base64.b32encode, base64.b85encode)
    ]


def legacy_exports() -> object:
    return [
        b"caf\xe9 \x80".decode("cp1252"),
        "h€".encode("utf-16").hex(),
        b"\xffA".decode(errors="replace"),
        "Да".encode("cp1251").hex(),
    ]


def japanese_export() -> object:
    return "請求書".encode("shift_jis").hex()


def binary_frame() -> object:
    frame = struct.pack(">IHqd", 1, 2, -3, 0.1)
    return [frame.hex(), struct.unpack(">IHqd", frame)]


def pickled_cache() -> object:
    return pickle.loads(pickle.dumps({"a": (1, 2**40, "é")}))


def gzip_report() -> object:
    return [
        gzip.decompress(gzip.compress(b"row\n" * 20)).decode(),
        zlib.crc32(b"row"),
        zlib.decompress(zlib.compress(b"x", 9)).decode(),
    ]


def bzip_report() -> object:
    return bz2.decompress(bz2.compress(b"row\n" * 20)).decode()


def xz_report() -> object:
    return lzma.decompress(lzma.compress(b"row\n" * 20)).decode()


def zip_export() -> object:
    out = io.BytesIO()
    with zipfile.ZipFile(out, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("a.csv", "a,b")
    with zipfile.ZipFile(out) as archive:
        return [archive.namelist(), archive.read("a.csv").decode()]


def tar_export() -> object:
    out, entry = io.BytesIO(), tarfile.TarInfo("a.txt")
    entry.size = 2
    with tarfile.open(fileobj=out, mode="w:gz") as archive:
        archive.addfile(entry, io.BytesIO(b"hi"))
    with tarfile.open(fileobj=io.BytesIO(out.getvalue())) as archive:
        return archive.extractfile("a.txt").read().decode()


def scratch_file() -> object:
    with tempfile.NamedTemporaryFile("w+", suffix=".csv") as file:
        file.write("a,é\n")
        file.seek(0)
        return file.read()


def scratch_folder() -> object:
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "a.txt").write_text("hi")
        return [(path.name, path.stat().st_size) for path in Path(folder).glob("*.txt")]


def sql_report() -> object:
    database = sqlite3.connect(":memory:")
    database.execute("create table sales (cents)")
    database.executemany("insert into sales values (?)", [(1,), (2,)])
    return database.execute("select sum(cents) from sales").fetchall()
