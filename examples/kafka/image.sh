# The recipe of this example's image.tar, for setup/container-images.sh.
# shellcheck shell=bash disable=SC2154  # that script sets the variables

command -v mvn >/dev/null || die "$EX_HOST" "this example needs Maven, which fetches Kafka's broker"
cat >pom.xml <<'POM'
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>example</groupId>
  <artifactId>kafka</artifactId>
  <version>1</version>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.4.0</version></dependency>
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>1.7.36</version></dependency>
  </dependencies>
</project>
POM
mvn --quiet --batch-mode dependency:copy-dependencies "-DoutputDirectory=$PWD/kafka/kafka"
install -D "$sources/start.sh" kafka/usr/bin/start-kafka
ln -s busybox kafka/usr/bin/sh
mkdir kafka/tmp
layer kafka

# Only the modules of Java that Kafka uses, a shell and their libraries, because emulated workers unpack images slowly.
modules=java.desktop,java.management,java.naming,java.security.jgss,java.security.sasl,java.sql,jdk.management,jdk.unsupported
programs='/usr/bin/busybox /java/bin/java /java/lib/server/libjvm.so'
files="{ echo /java /usr/bin/busybox; chroot \"\$1\" ldd $programs; } | grep -o '/[^ :]*' | grep -v '^/java/' | cut -c 2- | sort -u"
# Java's packages cannot be installed without the directory of their manuals.
debian_layer openjdk-25-jdk-headless --setup-hook="mkdir -p \"\$1/usr/share/man/man1\"" \
  --customize-hook="chroot \"\$1\" jlink --add-modules $modules --no-header-files --no-man-pages --output /java" \
  --customize-hook="$files | chroot \"\$1\" tar --create --dereference --files-from=- >'$PWD/java.tar'"
rm debian.tar
image example/kafka:1 '{"Entrypoint": ["start-kafka"]}' java kafka
