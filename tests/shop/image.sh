# The recipe of this application's image, for setup/container-images.sh.
# shellcheck shell=bash disable=SC2154  # that script sets the variables

postgresql_layer
install -D "$sources/database.sh" shop/usr/local/bin/database
install -D "$sources/orders.sh" shop/www/cgi-bin/orders
layer shop
image shop:1 '{"Cmd": ["httpd", "-f", "-p", "8080", "-h", "/www"], "User": "postgres"}' debian shop
