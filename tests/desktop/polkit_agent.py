"""Stands in for a desktop's polkit dialog: notes each question in ~/dialogs, and answers it with the password."""

import os
import subprocess
from pathlib import Path

import dbus
import dbus.service
from dbus.mainloop.glib import DBusGMainLoop
from gi.repository import GLib

POLKIT = "org.freedesktop.PolicyKit1"
DIALOGS = Path.home() / "dialogs"


class Agent(dbus.service.Object):
    @dbus.service.method(f"{POLKIT}.AuthenticationAgent", in_signature="sssa{ss}sa(sa{sv})")
    def BeginAuthentication(self, action, _message, _icon, _details, cookie, _identities):
        with DIALOGS.open("a") as dialogs:
            print(action, file=dialogs)
        answer = f"{cookie}\ncorrect-horse\n".encode()
        subprocess.run(["/usr/lib/polkit-1/polkit-agent-helper-1", "ann"], input=answer, capture_output=True, check=True)


bus = dbus.SystemBus(mainloop=DBusGMainLoop())
agent = Agent(bus, "/agent")
authority = dbus.Interface(bus.get_object(POLKIT, "/org/freedesktop/PolicyKit1/Authority"), f"{POLKIT}.Authority")
authority.RegisterAuthenticationAgent(("unix-session", {"session-id": os.environ["XDG_SESSION_ID"]}), "C", "/agent")
DIALOGS.touch()
GLib.MainLoop().run()
