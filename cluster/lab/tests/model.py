"""Holds the lab's EC2 against the published model of its API, which botocore brings.

Reads {"endpoint": URL, "actions": {ACTION: [PARAMETER]}, "requests": [FORM]} and prints each difference.
"""
import json
import sys
import urllib.error
import urllib.parse
import urllib.request
import xml.etree.ElementTree as tree

import botocore.session

MODEL = botocore.session.get_session().get_service_model("ec2")
NAMESPACE = "{http://ec2.amazonaws.com/doc/2016-11-15/}"


def parameter(name, shape):
    """As EC2's protocol names an input."""
    if "queryName" in shape.serialization:
        return shape.serialization["queryName"]
    name = shape.serialization.get("name", name)
    return name[0].upper() + name[1:]


def differences(element, shape, path):
    """What in an answer the model does not know."""
    text = (element.text or "").strip()
    if shape.type_name == "structure":
        members = {member.serialization.get("name", name): member for name, member in shape.members.items()}
        for child in element:
            name = child.tag.removeprefix(NAMESPACE)
            if name in members:
                yield from differences(child, members[name], f"{path}.{name}")
            else:
                yield f"{path} has no {name}"
    elif shape.type_name == "list":
        for child in element:
            if child.tag != NAMESPACE + shape.member.serialization.get("name", "item"):
                yield f"{path} is a list and has {child.tag}"
            yield from differences(child, shape.member, f"{path}[]")
    elif shape.type_name == "boolean" and text not in ("true", "false"):
        yield f"{path} is no boolean: {text}"
    elif shape.type_name in ("integer", "long") and not text.lstrip("-").isdigit():
        yield f"{path} is no number: {text}"
    elif getattr(shape, "enum", None) and text not in shape.enum:
        yield f"{path} has no value {text}"


def answer(endpoint, form):
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(endpoint, form.encode(), 10) as got:
            return got.status, got.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()


def check(given):
    for action, names in given["actions"].items():
        known = {parameter(name, shape) for name, shape in MODEL.operation_model(action).input_shape.members.items()}
        yield from (f"{action} has no parameter {name}" for name in names if name not in known)
    for form in given["requests"]:
        action = dict(urllib.parse.parse_qsl(form))["Action"]
        status, body = answer(given["endpoint"], form)
        root = tree.fromstring(body)
        if status != 200:
            yield f"{form}: {status} {body.decode()}"
        elif root.tag != f"{NAMESPACE}{action}Response":
            yield f"{action} is answered by {root.tag}"
        else:
            root[:] = [child for child in root if child.tag != NAMESPACE + "requestId"]
            # Some outputs have no members: EC2 answers <return>true</return> all the same.
            shape = MODEL.operation_model(action).output_shape
            if shape is not None:
                yield from differences(root, shape, action)


found = list(check(json.load(sys.stdin)))
print("\n".join(found))
sys.exit(1 if found else 0)
