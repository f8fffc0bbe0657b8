"""moto's server on loopback, with five corrections where it differs from AWS."""

from typing import Any

from moto.ec2.models.elastic_block_store import EBSBackend
from moto.ec2.models.elastic_network_interfaces import NetworkInterface
from moto.ec2.models.instances import Instance, InstanceBackend
from moto.ec2.models.launch_templates import LaunchTemplateBackend
from moto.ec2.responses.instances import InstanceResponse
from moto.server import main

terminate, create_volume = Instance.terminate, EBSBackend.create_volume
create_template, run = LaunchTemplateBackend.create_launch_template, InstanceBackend.run_instances
filter_value = NetworkInterface.get_filter_value


def terminate_and_free(instance: Instance) -> Any:
    """The interfaces of a terminated instance become free, and the one that EC2 created with it is deleted."""
    state = terminate(instance)
    for interface in (one for one in instance.nics.values() if one.instance is instance):
        interface.instance = interface.attachment_id = interface.device_index = None
        interface.status = "available"
        if interface.description == "Primary network interface":
            instance.ec2_backend.enis.pop(interface.id, None)
    return state


def create_volume_of_image(backend: EBSBackend, size: int | None, *arguments: Any, **options: Any) -> Any:
    """A root volume needs no size, because the image has one."""
    return create_volume(backend, size or 8, *arguments, **options)


def create_template_as_given(backend: LaunchTemplateBackend, name: str, description: str, data: Any, tags: Any) -> Any:
    """A template's own tags are no part of its data."""
    data["TagSpecifications"] = [one for one in data.get("TagSpecifications", []) if one["ResourceType"] != "launch-template"]
    return create_template(backend, name, description, data, tags)


def run_on_interface_of_template(backend: InstanceBackend, *arguments: Any, **options: Any) -> Any:
    """An instance gets the network interface that its launch template names."""
    if template := options.get("launch_template"):
        options["nics"] = backend._get_template_from_args(template).data["NetworkInterfaces"]
    return run(backend, *arguments, **options)


def filter_value_with_public_ip(interface: NetworkInterface, name: str) -> Any:
    """Interfaces can be selected by their public address."""
    return (interface.public_ip or "") if name == "addresses.association.public-ip" else filter_value(interface, name)


NetworkInterface.get_filter_value = filter_value_with_public_ip
LaunchTemplateBackend.create_launch_template = create_template_as_given
Instance.terminate, EBSBackend.create_volume = terminate_and_free, create_volume_of_image
InstanceBackend.run_instances = run_on_interface_of_template
InstanceResponse._validate_block_device_mapping = staticmethod(lambda mapping: None)
main(["-H", "127.0.0.1", "-p", "5000"])
