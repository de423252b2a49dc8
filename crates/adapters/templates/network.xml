<network>
  <name>{{ plan.name }}</name>
  <uuid>{{ plan.uuid }}</uuid>
  <metadata>
    <ktcw:cluster xmlns:ktcw='{{ namespace }}' name='{{ owner.cluster }}' instance='{{ owner.instance }}' state-dir='{{ state_dir }}' plan='{{ digest }}'/>
  </metadata>
{%- if !plan.isolated && !plan.namespace %}
  <forward mode='nat'/>
{%- endif %}
  <bridge name='{{ plan.bridge }}' stp='off' delay='0'/>
{%- if let Some(overlay) = plan.overlay %}
  <mtu size='{{ overlay.mtu }}'/>
{%- endif %}
{%- if plan.isolated && !plan.namespace %}
  <dns enable='no'/>
{%- endif %}
{%- if !plan.namespace %}
  <ip family='ipv4' address='{{ plan.gateway }}' prefix='{{ plan.subnet.prefix_len() }}'/>
{%- endif %}
</network>
