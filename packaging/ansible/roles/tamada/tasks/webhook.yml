---
- name: Set the webhook
  ansible.builtin.import_tasks: ctl.yml
  vars:
    tamada_arguments: [notify, webhook, '-']
    tamada_input: '{{ tamada_webhook }}'
