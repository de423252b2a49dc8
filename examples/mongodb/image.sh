# The recipe of this example's image.tar, for setup/container-images.sh.
# shellcheck shell=bash disable=SC2154  # that script sets the variables

python3 -m pip install --quiet --target "$fresh/packages" pymongo==4.15.3 dnspython==2.8.0 ||
  die "$EX_HOST" "could not install PyMongo; this example needs pip (Debian: python3-pip)"
conda_image mongodb 8.3.7 mongodb mongod
