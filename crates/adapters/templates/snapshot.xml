<domainsnapshot>
  <name>{{ name }}</name>
  <description>{{ description }}</description>
  <memory snapshot='internal'/>
  <disks>
{%- for disk in disks %}
    <disk name='{{ disk.target }}' snapshot='{{ disk.how }}'/>
{%- endfor %}
  </disks>
{%- if let Some(domain_xml) = domain_xml %}
  <state>paused</state>
  <creationTime>1</creationTime>
  {{ domain_xml|safe }}
{%- endif %}
</domainsnapshot>
