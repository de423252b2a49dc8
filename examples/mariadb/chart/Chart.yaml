apiVersion: v2
name: mariadb
version: 0.1.0
