<volume type='file'>
  <name>{{ volume.name }}</name>
  <capacity unit='bytes'>{{ volume.capacity }}</capacity>
  <allocation unit='bytes'>0</allocation>
  <target>
    <format type='{{ format }}'/>
    <permissions>
      <mode>{{ mode }}</mode>
    </permissions>
{%- if format == "qcow2" %}
    <compat>{{ self::QCOW2_COMPAT }}</compat>
{%- endif %}
  </target>
{%- if let Some(backing) = volume.backing %}
  <backingStore>
    <path>{{ backing }}</path>
    <format type='qcow2'/>
  </backingStore>
{%- endif %}
</volume>
