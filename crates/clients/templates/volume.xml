<volume type='file'>
  <name>{{ volume.name }}</name>
  <capacity unit='bytes'>{{ volume.capacity }}</capacity>
  <allocation unit='bytes'>0</allocation>
  <target>
    <format type='{{ format }}'/>
    <permissions>
      <mode>{{ mode }}</mode>
    </permissions>
{#- The default of libvirt is version 2, which cannot grow while it has a snapshot. #}
{%- if format == "qcow2" %}
    <compat>1.1</compat>
{%- endif %}
  </target>
{%- if let Some(backing) = volume.backing %}
  <backingStore>
    <path>{{ backing }}</path>
    <format type='qcow2'/>
  </backingStore>
{%- endif %}
</volume>
