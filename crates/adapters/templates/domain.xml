<domain type='{{ domain_type }}'>
  <name>{{ plan.name }}</name>
  <uuid>{{ plan.uuid }}</uuid>
  <genid/>
  <metadata>
    <ktcw:cluster xmlns:ktcw='{{ namespace }}' name='{{ owner.cluster }}' instance='{{ owner.instance }}' node='{{ node }}' state-dir='{{ state_dir }}' plan='{{ digest }}'/>
  </metadata>
  <memory unit='MiB'>{{ plan.memory_mib }}</memory>
  <vcpu>{{ plan.cpus }}</vcpu>
  <os>
    <type arch='x86_64' machine='q35'>hvm</type>
    <kernel>{{ kernel }}</kernel>
{%- if let Some(initrd) = initrd %}
    <initrd>{{ initrd }}</initrd>
{%- endif %}
    <cmdline>{{ cmdline }}</cmdline>
  </os>
  <features>
    <acpi/>
    <apic/>
{%- if let Some(mib) = plan.translations_mib %}
    <tcg>
      <tb-cache unit='MiB'>{{ mib }}</tb-cache>
    </tcg>
{%- endif %}
  </features>
{%- match cpu %}
{%- when Cpu::Host %}
  <cpu mode='host-passthrough' check='none'/>
{%- when Cpu::HostWithout(feature) %}
  <cpu mode='host-passthrough' check='none'>
    <feature policy='disable' name='{{ feature }}'/>
  </cpu>
{%- when Cpu::Named(model) %}
  <cpu mode='custom' match='exact' check='none'>
    <model fallback='forbid'>{{ model }}</model>
  </cpu>
{%- when Cpu::Modified { model, removed, added } %}
  <cpu mode='custom' match='exact' check='none'>
    <model fallback='forbid'>{{ model }}</model>
    <feature policy='disable' name='{{ removed }}'/>
    <feature policy='require' name='{{ added }}'/>
  </cpu>
{%- endmatch %}
  <clock offset='utc'>
    <timer name='hpet' present='no'/>
  </clock>
  <on_poweroff>destroy</on_poweroff>
  <on_reboot>restart</on_reboot>
  <on_crash>destroy</on_crash>
  <devices>
{%- for disk in disks %}
    <disk type='file' device='disk' model='virtio-non-transitional'>
      <driver name='qemu' type='{{ disk.format }}'
        {%- if let Some(cache) = disk.cache %} cache='{{ cache }}'{% endif %}
        {%- if let Some(io) = disk.io %} io='{{ io }}'{% endif %}
        {%- if !disk.readonly %} discard='unmap'{% endif %}/>
      <source file='{{ disk.path }}'/>
      <target dev='{{ disk.target }}' bus='virtio'/>
{%- if disk.readonly %}
      <readonly/>
{%- endif %}
      <serial>{{ disk.serial }}</serial>
      <address type='pci' domain='0x0000' bus='0x00' slot='{{ disk.slot }}' function='0x0'/>
    </disk>
{%- endfor %}
    <interface type='network'>
      <mac address='{{ plan.mac }}'/>
      <source network='{{ plan.network }}'/>
      <model type='virtio-non-transitional'/>
      <rom enabled='no'/>
      <address type='pci' domain='0x0000' bus='0x00' slot='0x02' function='0x0'/>
    </interface>
    <rng model='virtio-non-transitional'>
      <backend model='random'>/dev/urandom</backend>
      <address type='pci' domain='0x0000' bus='0x00' slot='0x03' function='0x0'/>
    </rng>
    <memballoon model='virtio-non-transitional' freePageReporting='on'>
      <address type='pci' domain='0x0000' bus='0x00' slot='0x04' function='0x0'/>
    </memballoon>
    <serial type='pty'>
      <log file='{{ console_log }}' append='on'/>
      <target type='isa-serial' port='0'/>
    </serial>
    <console type='pty'>
      <target type='serial' port='0'/>
    </console>
    <controller type='usb' model='none'/>
  </devices>
{%- if !environment.is_empty() %}
  <qemu:commandline xmlns:qemu='http://libvirt.org/schemas/domain/qemu/1.0'>
{%- for (name, value) in environment %}
    <qemu:env name='{{ name }}' value='{{ value }}'/>
{%- endfor %}
  </qemu:commandline>
{%- endif %}
</domain>
