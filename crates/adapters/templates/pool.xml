<pool type='dir'>
  <name>{{ name }}</name>
  <uuid>{{ uuid }}</uuid>
  <target>
    <path>{{ path }}</path>
    <permissions>
      <mode>0711</mode>
    </permissions>
  </target>
</pool>
